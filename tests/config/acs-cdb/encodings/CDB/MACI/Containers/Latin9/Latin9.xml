<?xml version="1.0" encoding="ISO-8859-15"?>
<!-- 5 € -->
<Container xmlns="urn:schemas-cosylab-com:Container:1.0" ImplLang="py"/>
